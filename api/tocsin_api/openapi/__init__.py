"""The OpenAPI document and the page `/docs`, both generated from the table of operations."""

from tocsin_api.openapi.specification import document

__all__ = ["document"]
