"""Certificate authority for tests, which issues certificates for `localhost`."""

from __future__ import annotations

from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from tocsin import clock


class Authority:
    """Certificate authority. With `old`, it signs as before RFC 5280, which Python rejects by default."""

    def __init__(self, *, old: bool = False) -> None:
        self._old = old
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.pem = self._sign("authority", self.key, ca=True)

    def issue(self, name: str) -> tuple[str, str]:
        """Return a new certificate and its private key."""
        key = ec.generate_private_key(ec.SECP256R1())
        no_encryption = serialization.NoEncryption()
        key_format = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, no_encryption)
        return self._sign(name, key), key.private_bytes(*key_format).decode()

    def _sign(self, name: str, key: ec.EllipticCurvePrivateKey, *, ca: bool = False) -> str:
        now = clock.now()
        builder = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
            .issuer_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "authority")]))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=not self._old)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False
            )
        )
        if ca:
            usage = dict.fromkeys(("content_commitment", "key_encipherment", "data_encipherment"), False)
            usage |= dict.fromkeys(("key_agreement", "encipher_only", "decipher_only"), False)
            builder = builder.add_extension(
                x509.KeyUsage(digital_signature=True, key_cert_sign=True, crl_sign=True, **usage),
                critical=True,
            )
        return builder.sign(self.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()
