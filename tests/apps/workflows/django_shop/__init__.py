"""Django project whose activities use the ORM."""
