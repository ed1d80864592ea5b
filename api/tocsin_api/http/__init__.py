"""Parts of HTTP that all operations share: requests, responses, queries, pagination and problems."""
