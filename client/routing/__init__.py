"""Routes from the name servers, and requests that find the leader of a broker group."""
