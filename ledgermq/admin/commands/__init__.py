"""mqadmin's subcommands, grouped by subject."""
