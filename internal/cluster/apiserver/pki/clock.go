package pki

import (
	"fmt"
	"time"
)

// earliestValidTime is older than this program, so a clock that shows an earlier time is wrong.
var earliestValidTime = time.Date(2025, 1, 1, 0, 0, 0, 0, time.UTC)

// notAfter returns the expiry of a new certificate. It never counts from before earliestValidTime: with a clock at
// 1970, a CA would expire as soon as the clock is corrected.
func (a *Authority) notAfter(lifetime time.Duration) time.Time {
	if now := a.now(); now.After(earliestValidTime) {
		return now.Add(lifetime)
	}
	return earliestValidTime.Add(lifetime)
}

// backdate signs the authority's certificate again with an earlier start, if it is not yet valid. Key, subject and
// expiry stay, so clients that trust the old certificate accept everything that the new one signs.
func (a *Authority) backdate() error {
	// Do nothing if the certificate has already started. Also leave a CA alone that is not self-signed.
	if !a.now().Before(a.cert.NotBefore) || a.cert.CheckSignatureFrom(a.cert) != nil {
		return nil
	}

	p, err := a.issue("ca", new(*a.cert), a.key)
	if err != nil {
		return fmt.Errorf("the clock is before the start of the certificate authority; set the clock (%w)", err)
	}

	// The old start time was once the present, so clockWarning warns until the clock has reached it.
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
