"""Runs a broker for whose retention an hour lasts 10 ms, so that log files can expire in a run."""

from ledgermq.broker.__main__ import main
from ledgermq.broker.log import retention_rules

if __name__ == "__main__":
    retention_rules._HOUR_MS = 10
    main()
