"""What others get: the packages of a release, images for containers, and the examples for them."""
