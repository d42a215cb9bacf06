package monitor

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/fencelock/fencelock/internal/input"
)

const (
	// expiresSoon is how long before the expiry of a certificate the warnings begin. The
	// alert in deploy/prometheus uses the same time.
	expiresSoon = 30 * 24 * time.Hour

	// warnEvery is the time between two warnings.
	warnEvery = 24 * time.Hour
)

// CertFile is a certificate file that a member uses.
type CertFile struct {
	Use  string // client, client_ca, peer or peer_ca
	Path string
	Once bool // the file is read only when the member starts

	// InUse returns the certificate that the member presents, which is an older one if it has refused the file. It is nil for a CA.
	InUse func() *tls.Certificate
}

// Expiry reports when the certificates of a member expire, as a metric and, if that is
// soon, in the log. If a file has several certificates, the first to expire counts.
type Expiry struct {
	desc  *prometheus.Desc
	files []CertFile
	log   *zap.Logger

	mu   sync.Mutex
	ends []time.Time // when each file's first certificate expires; zero: not read yet
}

// NewExpiry reads the files and logs a warning for each one that expires soon.
func NewExpiry(files []CertFile, log *zap.Logger) *Expiry {
	e := &Expiry{files: files, log: log, ends: make([]time.Time, len(files))}
	e.desc = prometheus.NewDesc("fencelock_certificate_expiry_timestamp_seconds",
		"When the first certificate in a file that the member uses expires, in seconds since 1970.", []string{"use", "file"}, nil)
	e.warn()
	return e
}

// read reads the files again and returns when they expire.
func (e *Expiry) read() []time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, f := range e.files {
		if f.Once && !e.ends[i].IsZero() {
			continue
		}
		if end, err := f.end(); err == nil {
			e.ends[i] = end
		}
	}
	return append([]time.Time{}, e.ends...)
}

// end returns when the first certificate in the file expires.
func (f CertFile) end() (first time.Time, err error) {
	list, err := f.certificates()
	if err != nil {
		return first, err
	}

	for _, der := range list {
		cert, err := x509.ParseCertificate(der)
		if err == nil && (first.IsZero() || cert.NotAfter.Before(first)) {
			first = cert.NotAfter
		}
	}
	if first.IsZero() {
		return first, errors.New("no certificate in it")
	}
	return first, nil
}

// certificates returns the certificates in DER.
func (f CertFile) certificates() (list [][]byte, err error) {
	if f.InUse != nil {
		return f.InUse().Certificate, nil
	}

	text, err := input.ReadFile(f.Path)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		list = append(list, block.Bytes)
	}
	return list, nil
}

// Err returns an error if one of the member's own certificates has expired, which prevents new
// connections. CAs are ignored, because a file may hold an expired CA alongside its successor.
func (e *Expiry) Err() error {
	for i, end := range e.read() {
		if f := e.files[i]; f.InUse != nil && !end.IsZero() && time.Now().After(end) {
			return fmt.Errorf("certificate %s: it expired at %v; replace it", f.Path, end)
		}
	}
	return nil
}

// Run repeats the warnings daily until ctx ends.
func (e *Expiry) Run(ctx context.Context) {
	ticker := time.NewTicker(warnEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			e.warn()
		}
	}
}

func (e *Expiry) warn() {
	for i, end := range e.read() {
		left := time.Until(end)
		if end.IsZero() || left > expiresSoon {
			continue
		}

		text := "a certificate expires soon; replace it"
		if left <= 0 {
			text = "a certificate has expired; replace it"
		}
		if e.files[i].Once {
			text += ", and restart the member"
		}
		e.log.Warn(text, zap.String("file", e.files[i].Path), zap.Time("expires", end), zap.Int("days left", int(left/(24*time.Hour))))
	}
}

// Describe implements prometheus.Collector.
func (e *Expiry) Describe(to chan<- *prometheus.Desc) { to <- e.desc }

// Collect implements prometheus.Collector.
func (e *Expiry) Collect(to chan<- prometheus.Metric) {
	for i, end := range e.read() {
		if !end.IsZero() {
			to <- prometheus.MustNewConstMetric(e.desc, prometheus.GaugeValue, float64(end.Unix()), e.files[i].Use, e.files[i].Path)
		}
	}
}
