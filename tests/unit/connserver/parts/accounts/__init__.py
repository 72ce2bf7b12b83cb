"""Tests of `Accounts`."""
