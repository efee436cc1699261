"""A Promela model of elections, admission and changes of members, checked with Spin."""
