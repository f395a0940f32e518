"""A measure of the steps for which the interruption of a read would have to wait."""

from types import FrameType

from ironkv.interruption import unfinished_frame


class Wait:
    """Steps for which an interruption of a read would have to wait."""

    def __init__(self) -> None:
        self.longest = (0, "")
        """The most steps, and the function that has taken them."""
        self._steps = 0
        self._frame: FrameType | None = None
        self._unfinished: FrameType | None = None

    def step(self, frame: FrameType, event: str) -> None:
        if event == "call" or frame is not self._frame:
            self._frame = frame
            self._unfinished = unfinished_frame(frame)
        if self._unfinished is None:
            return
        if event == "call" and self._unfinished is frame:  # also a generator that continues after a yield
            self._steps = 0
        self._steps += 1
        if self._steps > self.longest[0]:
            self.longest = self._steps, self._unfinished.f_code.co_qualname


class Ended(BaseException):
    pass
