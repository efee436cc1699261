"""Generates the reference pages of docs/ from the code, and builds the site: `./test.sh site`."""
