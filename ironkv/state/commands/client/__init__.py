"""Commands about client connections."""
