"""The access keys of a confined cluster. The service verifies the signatures, and returns keys without their secret."""

from __future__ import annotations

import msgspec

from deploy.server import confinement
from frontend.wire.auth.access_keys import AccessKey, AccessKeyError, AccessKeys
from frontend.wire.auth.sigv4 import InvalidSignature, NotSigned, SignedToken


class BrokeredKeys(AccessKeys):
    """The keys in a file that only the service can read."""

    def find(self, key_id: str) -> AccessKey | None:
        """Return an active key, or None. Raise AccessKeyError if the service does not answer."""
        try:
            with confinement.calling("find_key", key_id) as found:
                key: AccessKey | None = msgspec.json.decode(found, type=AccessKey | None)
        except OSError as error:
            raise AccessKeyError(f"the service could not look up an access key: {error}") from error
        return key


def verify_token(text: str, _keys: AccessKeys, region: str) -> SignedToken:
    """Do what `sigv4.verify_token` does, with the service's keys."""
    try:
        return confinement.call(SignedToken, "verify_token", text.encode(errors="replace").decode(), region)
    except OSError as error:
        match error:
            case confinement.Refusal(kind=NotSigned.__name__):
                raise NotSigned from None
            case confinement.Refusal(kind=InvalidSignature.__name__):
                raise InvalidSignature(str(error)) from None
        raise AccessKeyError(f"the service could not verify a token: {error}") from error
