"""`nebula doctor`: checks a cluster, and says what to do."""
