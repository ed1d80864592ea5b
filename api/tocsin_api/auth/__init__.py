"""Authentication and authorization: tokens, browser sessions and OpenID providers."""
