"""`Node`, as a program uses it."""
