"""The records that workers and Celery handle, from their fetch to their commit or acknowledgement."""
