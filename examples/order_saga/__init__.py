"""Django project with an order saga; docs/transactions.md explains how to run it."""
