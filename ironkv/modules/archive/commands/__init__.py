"""The commands of an uploader. All are LOCAL, so only their declarations are here."""
