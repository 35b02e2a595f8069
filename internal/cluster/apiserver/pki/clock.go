package pki

import (
	"fmt"
	"time"
)

// earliestValidTime is a date before this program was written. A clock that shows an earlier time must be wrong.
var earliestValidTime = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// notAfter returns the expiry of a new certificate. If the clock is before earliestValidTime, the lifetime counts from
// that date instead. Otherwise a CA created in "1970" would expire as soon as the clock is corrected.
func (a *Authority) notAfter(lifetime time.Duration) time.Time {
	if now := a.now(); now.After(earliestValidTime) {
		return now.Add(lifetime)
	}
	return earliestValidTime.Add(lifetime)
}

// backdate re-signs the CA certificate with an earlier NotBefore if it is not valid yet. The key, subject and expiry do
// not change, so clients can keep using the old CA certificate.
func (a *Authority) backdate() error {
	// Do nothing if the certificate's validity has begun, or if it is not self-signed.
	if !a.now().Before(a.cert.NotBefore) || a.cert.CheckSignatureFrom(a.cert) != nil {
		return nil
	}

	p, err := a.issue("ca", new(*a.cert), a.key)
	if err != nil {
		return fmt.Errorf("the clock is before the start of the certificate authority; set the clock (%w)", err)
	}

	// The clock has shown the old NotBefore once, so it is probably wrong now. Warn until it reaches that time again.
	a.minValidTime = a.cert.NotBefore
	a.certPEM = p.CertPEM
	a.Backdated = true
	_, a.cert, _, err = a.readPair("ca")
	return err
}

// clockWarning returns a warning if the clock is in the past, or "".
func (a *Authority) clockWarning() string {
	if !a.now().Before(a.minValidTime) {
		return ""
	}
	return fmt.Sprintf("the clock shows %s UTC, which is in the past, so image pulls and older copies of the kubeconfig "+
		"can fail; set the clock: timedatectl set-ntp true, or date -s", a.now().UTC().Format(time.DateTime))
}
