"""Tests of `Purchases`."""
