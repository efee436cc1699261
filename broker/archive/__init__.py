"""The archive of a group: its log in a bucket or a folder."""
