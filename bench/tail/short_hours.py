"""Runs a broker for whose retention an hour lasts 10 ms, so that log files can expire in a run."""

from ledgermq.broker.__main__ import main
from ledgermq.broker.retention.cleaning import age_clock

if __name__ == "__main__":
    age_clock._HOUR_MS = 10
    main()
