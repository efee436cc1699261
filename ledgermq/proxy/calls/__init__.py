"""The handlers of gRPC calls; `table.py` lists them."""
