/* Takes tuples that cannot be part of a reference cycle out of the garbage collector's lists.
   `nebula/broker/process/garbage.py` says why. */
#pragma once
#include "python_api.h"

/* untrack_tuples(list_objects, phase, info): untracks such tuples in the list that `list_objects()` returns. The other
   arguments are those of `gc.callbacks`, and are ignored.

   The list may have a tuple that another thread is still filling, and cannot resize while the list refers to it. So the
   list is made and released here, where no other thread runs. */
PYTHON_FUNCTION(untrack_tuples);
