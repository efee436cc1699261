"""mqadmin, the command line for operators."""
