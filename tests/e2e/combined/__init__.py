"""Features in combination, on a clock that the tests drive."""
