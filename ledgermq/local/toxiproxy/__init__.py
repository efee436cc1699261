"""The program toxiproxy-server and its HTTP API."""
