"""Keeps Python programs that were written for earlier releases working. Nothing here is needed to understand Nebula.

- `deprecation`: the one function that issues deprecation warnings.
- `arguments`: renamed arguments, fields and methods, and the two argument orders of the Twisted client's poll.
- `modules`: former import paths. One of them is a script, which `acls_script` implements.
- `exports`: makes a class report its public module, so that moving its file needs no such path.
- `pickles`: the field orders in old pickles.
- `rows`: named tuples that were released with two lengths.
- `letter_hook`: shows dead letters to subclasses that override the client's publish method.

`docs/public-api.md` declares what is public, and lists the deprecations. An internal name can change without any code
here. Stored formats and calls between nodes are versioned by cluster levels instead; see `nebula.levels`.
"""
