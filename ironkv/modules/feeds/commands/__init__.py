"""The command CHANGEFEED (`change_feeds`), and the cost of recording a write in a feed (`estimates`)."""
