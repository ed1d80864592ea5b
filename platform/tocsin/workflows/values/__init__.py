"""Arguments and results as JSON, and back as the types that the annotations declare."""
