"""Runs a program, its workers and the probe during the faults."""
