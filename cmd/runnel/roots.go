package main

// An image from scratch has no root certificates, which S3 and a cluster with TLS need. This package supplies Mozilla's,
// and only on a system that has none.
import _ "golang.org/x/crypto/x509roots/fallback"
