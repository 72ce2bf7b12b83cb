"""Sends alerts to a webhook: `machine` decides, `webhooks` delivers, and `process` connects them."""
