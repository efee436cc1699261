"""The steps of `mqadmin restoreTopic`."""
