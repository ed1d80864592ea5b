"""Features on a database with 400 days, which fails a transaction that locks many of them."""
