package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// cipherSuite is the first choice of Go's TLS 1.3 client on a CPU with AES instructions.
const cipherSuite = tls.TLS_AES_128_GCM_SHA256

// certificates describes the output of `accord cert new`. Centrifugo uses it too, so both systems
// have the same type of key and chain.
type certificates struct {
	sections          string // the TLS sections of cluster.toml
	certFile, keyFile string // of the first node
	trust             *tls.Config
}

// issueCertificates writes a CA and a certificate for each node to dir/tls.
func issueCertificates(accord, dir string, clients, peers [nodes]string) (certificates, error) {
	config, out := filepath.Join(dir, "cluster.toml"), filepath.Join(dir, "tls")
	if err := os.WriteFile(config, []byte(clusterConfig(dir, clients, peers)), 0o644); err != nil {
		return certificates{}, err
	}
	var diagnostics strings.Builder
	issue := command(accord, "cert", "new", "--config", config, "--out", out)
	issue.Stderr = &diagnostics
	sections, err := issue.Output()
	if err != nil {
		return certificates{}, fmt.Errorf("accord cert new: %w\n%s", err, &diagnostics)
	}
	ca, err := os.ReadFile(filepath.Join(out, "ca.pem"))
	if err != nil {
		return certificates{}, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return certificates{
		sections: string(sections),
		certFile: filepath.Join(out, "node-1.pem"),
		keyFile:  filepath.Join(out, "node-1.key"),
		trust:    &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13},
	}, nil
}
