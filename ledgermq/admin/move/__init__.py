"""Moves topics between brokers: `ledgermq move`, and `spreadTopic` and `retireGroup` of mqadmin."""
