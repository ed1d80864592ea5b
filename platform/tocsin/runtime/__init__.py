"""Parts that every server process needs: stop signals, cancellation and crash points."""
