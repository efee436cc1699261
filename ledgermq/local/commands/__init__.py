"""The subcommands of `ledgermq`, except `chaos`."""
