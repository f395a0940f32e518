"""CHANGEFEED (`change_feeds`), and the cost of the records that a write causes (`estimates`)."""
