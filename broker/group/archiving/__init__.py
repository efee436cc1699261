"""What the leader of a broker group does for its archive: upload, expire, report.

No write needs a lock or a condition, which some S3 servers lack:

- A deposed leader uploads only committed entries, under names that determine their content. It
  deletes only what a committed record has made unnecessary.
- A restored, copied or new group writes a generation of its own (`ownership.py`).
- If the store lacks the manifest or the newest directory, uploads stop until an operator acts. A
  new start would lose pieces when the real store returns.

The replicated state has a bounded size: it names the newest directory, and each directory names the
one before it. A log file stays until that state covers it, so a leader without the archive's
settings keeps the files too.
"""
