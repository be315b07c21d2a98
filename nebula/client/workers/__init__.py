"""The program's side of a worker: the threads or tasks that call its handler."""
