"""Apache Kafka as the judge: random programs are played against it and against Nebula, and what they saw is compared.

| module | what it holds |
|---|---|
| `programs` | what a program is, and how a seed becomes one |
| `stage` | one play of a program against one broker |
| `topics`, `records`, `groups`, `queues` | the steps that are raw requests |
| `clients`, `python_driver` | the steps that real clients take, and the processes that they live in |
| `verdicts` | where two plays differ, and which row of `nebula.wire.differences` explains it |
| `court` | both brokers; playing many programs, restarting the brokers for some, repeating and shrinking what differs |

Each 20th seed kills the broker in its middle, and 50 of those share one restart. A difference counts if three careful
plays show it again; the summary names the others, and counts the steps that were not compared. Steps, plays and
shrinking have time limits.

A new step is a function with `@step` that returns what it saw, and a line in `programs` that draws its arguments.
Each argument has a default, and a step works after any other steps, because shrinking leaves out both.
"""
