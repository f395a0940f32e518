"""Programs that build the documentation. They are not part of the wheel."""
