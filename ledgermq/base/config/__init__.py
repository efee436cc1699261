"""Reads properties files and the values of their keys."""
