"""Tests of the batched path of sends."""
