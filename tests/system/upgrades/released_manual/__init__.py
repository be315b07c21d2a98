"""The gate for programs: the last release's manual and examples, read from its commit, run against the checkout.

- Programs and commands run as `tests.system.manual.manual` describes, and so do the commands of ``bash`` blocks.
- A program must print the same lines as under the release, in any order.
  A command whose output is for programs must print what the page shows. Wording for people is not compared.
- A command that starts a node by hand must get as far as listening, in a network namespace of its own.
  Any other that needs other machines is only parsed, and a fragment of Python is checked against the signatures.

The modules:

- `breaks`: the intended breaks, each with its upgrade step and its line in the changelog.
- `scenes`: what some pages assume in their prose, such as a second cluster, and the runs of the larger examples.
- `pages`: plays one page.
- `__main__`: records `printed.json`, the output of the programs under the release. Run it after each release.
"""
