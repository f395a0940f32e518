"""A node that gives its uploader a minute for the last upload.

On a busy machine, the imports of a new uploader alone can take the usual five seconds.
"""

from ironkv.__main__ import main
from ironkv.modules.archive.node import uploader_supervisor

if __name__ == "__main__":
    uploader_supervisor.LAST_UPLOAD_S = 60.0  # type: ignore[misc]
    main()
