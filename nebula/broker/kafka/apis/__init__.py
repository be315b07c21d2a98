"""The Kafka API handlers: one module per family of APIs, one method per API. `../api_table.py` lists them."""
