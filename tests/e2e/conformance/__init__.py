"""One contract on every kind of task."""
