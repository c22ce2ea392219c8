"""The session components that commit and roll back together with the transaction."""

from __future__ import annotations

from typing import Protocol


class Participant(Protocol):
    """A session component with transactional state outside the write buffer, such as LISTEN or advisory locks."""

    def mark(self) -> int:
        """Return a number that identifies the current state, so that `rollback_to` and `undo` can return to it."""

    def rollback_to(self, mark: int) -> None:
        """Discard all changes requested since `mark`."""

    def undo(self, mark: int) -> None:
        """Discard the changes since `mark` for a statement that will be retried and probably repeat them."""

    def end_statement(self) -> None:
        """Clean up after the last attempt of a statement."""

    def proposing(self) -> None:
        """Prepare for the commit, just before the proposal is sent to the journal."""

    def ended(self, *, committed: bool) -> None:
        """Apply or discard the pending changes now that the transaction has ended."""


class Participants:
    """The participants of one session.

    Attributes:
        members: Each participant adds itself when it is constructed.
        are_enlisted: At least one of them must be notified when the transaction ends.
    """

    __slots__ = ("are_enlisted", "members")

    def __init__(self) -> None:
        self.members: list[Participant] = []
        self.are_enlisted = False

    def mark(self) -> tuple[int, ...]:
        """Return each participant's mark, for `roll_back`."""
        return tuple([each.mark() for each in self.members])

    def roll_back(self, marks: tuple[int, ...] | None, *, runs_again: bool = False) -> None:
        """Discard the changes since `marks`, or all changes if it is None."""
        for participant, mark in zip(self.members, marks or (0,) * len(self.members), strict=True):
            (participant.undo if runs_again else participant.rollback_to)(mark)

    def end(self, committed: bool) -> None:
        """Notify the participants that the transaction has ended."""
        self.are_enlisted = False
        for participant in self.members:
            participant.ended(committed=committed)
