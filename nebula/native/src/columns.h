/* Record batches as the buffers of Arrow columns. `nebula/tables/batches.py` describes these functions, and does the
   same in Python. */
#pragma once
#include "python_api.h"

PYTHON_FUNCTION(columns);
PYTHON_FUNCTION(json_lines);
