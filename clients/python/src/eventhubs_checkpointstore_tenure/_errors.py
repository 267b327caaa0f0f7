"""The store's exceptions."""

from typing import Any, Dict

from azure.eventhub import exceptions


class TenureError(Exception):
    """Raised when a call to the store fails."""

    def __init__(self, code: str, message: str, transient: bool) -> None:
        super().__init__(message)
        #: An error name from docs/serve-protocol.md, "no_service" or "forked".
        self.code = code
        #: Whether a retry can succeed.
        self.transient = transient


class OwnershipLostError(TenureError, exceptions.OwnershipLostError):
    """Raised when another consumer owns the partition, or has owned it in the meantime.

    The checkpoint was not written.
    """

    def __init__(self, message: str) -> None:
        super().__init__("ownership_lost", message, False)


def to_error(error: Dict[str, Any]) -> TenureError:
    """Converts the error object of a response to an exception."""
    data = error["data"]
    if data["name"] == "ownership_lost":
        return OwnershipLostError(error["message"])
    return TenureError(data["name"], error["message"], data["retry"])
