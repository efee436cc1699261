"""What the leader of a broker group does for its archive: upload, expire, report."""
