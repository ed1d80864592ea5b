"""Operations of the API by subject. A module has its rows of the table, its handlers and its models."""
