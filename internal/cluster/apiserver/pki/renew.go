package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

// issuedCert is a certificate that Renew keeps valid.
type issuedCert struct {
	template *x509.Certificate
	pair     KeyPair
	tls      *tls.Certificate
}

// CurrentCert returns the newest certificate for a name that was passed to ServerCert or ClientCert before. Callers can
// compare the returned pointer to detect a renewal.
func (a *Authority) CurrentCert(name string) (KeyPair, *tls.Certificate) {
	v, _ := a.issued.Load(name)
	return v.(issuedCert).pair, v.(issuedCert).tls
}

// Renew reissues the certificates that are not valid yet, or are past half of their lifetime. It is cheap if none is
// due, so it can be polled to notice jumps of the clock.
func (a *Authority) Renew() (renewed bool, err error) {
	if err := a.checkValidity(); err != nil {
		return false, err
	}
	for name, v := range a.issued.Range {
		if old := v.(issuedCert); a.needsRenewal(old.tls.Leaf) {
			_, issueErr := a.ensureCert(name.(string), old.template)
			renewed = renewed || issueErr == nil
			err = errors.Join(err, issueErr)
		}
	}
	return renewed, err
}

func (a *Authority) needsRenewal(c *x509.Certificate) bool {
	return a.now().Before(c.NotBefore) || c.NotAfter.Sub(a.now()) < a.Lifetime/2
}

// Check returns an error if the CA or one of its certificates is not valid now. It returns a warning if the CA expires
// within a year, or if the clock is in the past.
func (a *Authority) Check() (warning string, err error) {
	if err := a.checkValidity(); err != nil {
		return "", err
	}
	for _, v := range a.issued.Range {
		if c := v.(issuedCert); a.now().Before(c.tls.Leaf.NotBefore) || a.now().After(c.tls.Leaf.NotAfter) {
			return "", fmt.Errorf("%s is not valid now, and is not renewed yet; check that its folder can be written",
				c.pair.File)
		}
	}
	if a.cert.NotAfter.Sub(a.now()) < caLifetime/10 {
		return fmt.Sprintf("the certificate authority expires on %s; %s", formatDate(a.cert.NotAfter),
			a.recreateAdvice()), nil
	}
	return a.clockWarning(), nil
}

func (a *Authority) checkValidity() error {
	switch now := a.now(); {
	case now.Before(a.cert.NotBefore):
		return fmt.Errorf("the certificate authority is not valid before %s; if today is not %s, set the clock; "+
			"otherwise, restart the cluster", formatDate(a.cert.NotBefore), formatDate(now))
	case now.After(a.cert.NotAfter):
		return fmt.Errorf("the certificate authority expired on %s; if today is not %s, set the clock; otherwise, %s",
			formatDate(a.cert.NotAfter), formatDate(now), a.recreateAdvice())
	}
	return nil
}

func (a *Authority) recreateAdvice() string {
	return fmt.Sprintf("to create a new authority, stop the cluster, run `sudo find %s -name '*.pem' -delete`, and start "+
		"it again (all objects stay, but copies of the kubeconfig stop working)", a.dir)
}

func formatDate(t time.Time) string { return t.UTC().Format(time.DateOnly) }
