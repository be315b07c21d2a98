"""Mutants: deliberate faults of the product, each of which a test or a simulated world must notice.

A mutant breaks one rule, in one line. If nothing notices it, the net has a hole, and somebody could break that rule by
mistake. Then mend the net: a test, an invariant, a kind of world. Do not change the mutant.

    table.py        all mutants, each with what catches it
    damage.py       those of corrupt and unreadable files
    journal.py      those of the node's journal
    steady.py       those of steady groups
    tiers.py        those of tiered storage
    mutation.py     breaks a line of the product for a while
    catchers.py     tests, and kinds of simulated worlds (`tests/support/simulator/kinds.py`)
    __main__.py     the command

`python -m tests.support.mutants` shows what catches each mutant. With `--search 200 "older terms"`, it shows which
worlds notice that one within 200 seeds.

`tests.system.test_mutants` runs the table. `test_table.py` only checks that the broken lines are still there.
"""
