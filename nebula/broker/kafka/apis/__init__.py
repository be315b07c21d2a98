"""What a Kafka client may ask: one module for each family of calls, one function for each call. `../api_table.py` lists them."""
