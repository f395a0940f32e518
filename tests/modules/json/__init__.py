"""JSON commands. No Redis with JSON can be installed, so recorded answers and a plain model judge them."""
