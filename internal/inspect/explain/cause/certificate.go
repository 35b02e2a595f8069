package cause

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route/table"
)

// DiagnoseExpiry says so if a certificate is no longer valid; the cause is empty otherwise.
func (c *Cluster) DiagnoseExpiry(certificate *model.Certificate, which string) (d model.Finding) {
	if c.Now.After(certificate.NotAfter) && !certificate.NotAfter.IsZero() {
		return explain.ExpiredCertificateFinding(which, certificate.NotAfter)
	}
	return d
}

// IsAddress reports whether a host is an address. The model has only the names of a certificate.
func IsAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// DiagnoseCertificate says why clients reject what the Ingress proxy shows for a host; the cause is empty if they may
// accept it. t, byDefault and the Ingress with the rule may be nil.
func (in Ingresses) DiagnoseCertificate(host string, t *table.TLSEntry, byDefault *model.Certificate,
	i *model.Ingress) (d model.Finding) {
	switch {
	case t != nil && t.Certificate != nil && (t.Certificate.Covers(host) || IsAddress(host)):
		return in.DiagnoseExpiry(t.Certificate, "the certificate in Secret "+t.Secret)
	case t != nil && t.Certificate != nil:
		return wrongSecret(t.Secret, t.Certificate, host)
	case byDefault != nil && (byDefault.Covers(host) || IsAddress(host)):
		return in.DiagnoseExpiry(byDefault, "the default certificate")
	case (t == nil || t.Secret == "") && passthroughCure(i) != "":
		d = model.Finding{Text: "TLS for " + host + " is not passed through to the backend", Fix: passthroughCure(i)}
	case t == nil:
		d = model.Finding{
			Text: "no Ingress has TLS for " + host,
			Fix:  "add " + host + " to spec.tls of the Ingress, with a Secret that has a certificate for it",
		}
		if i != nil && len(i.TLS) > 0 && len(i.TLS[0].Hosts) > 0 {
			d.Text = fmt.Sprintf("spec.tls of Ingress %s names %s, not %s", i.Name,
				explain.JoinFirst(i.TLS[0].Hosts, ", "), host)
		}
	case t.Secret == "":
		d = model.Finding{
			Text: fmt.Sprintf("spec.tls of %s names no Secret", t.Source),
			Fix:  "set secretName to a Secret with a certificate for " + host,
		}
		d = cmp.Or(in.splitEntry(t, host), d)
	default:
		d = in.unusableSecret(t, host)
	}

	d.Text += ", so the proxy shows its default certificate"
	return d
}

// splitEntry recognizes an entry of spec.tls that a stray dash has cut into its hosts and its Secret.
func (in Ingresses) splitEntry(t *table.TLSEntry, host string) (d model.Finding) {
	i := in.Snapshot.Ingress(t.Source.ObjectName)
	if i == nil {
		return d
	}
	at := slices.IndexFunc(i.TLS, func(e model.IngressTLS) bool { return len(e.Hosts) == 0 && e.Secret != "" })
	if at >= 0 {
		d.Text = fmt.Sprintf("spec.tls of %s has %s and Secret %s in two separate entries", t.Source, host,
			i.TLS[at].Secret)
		d.Fix = "remove the stray dash, so that hosts and secretName are in one entry"
	}
	return d
}

func wrongSecret(name string, c *model.Certificate, host string) model.Finding {
	return model.Finding{
		Text: fmt.Sprintf("the certificate in Secret %s is for %s, not for %s", name, explain.SummarizeList(c.Names), host),
		Fix:  "put a certificate for " + host + " into that Secret",
	}
}

// unusableSecret says why the Secret that an Ingress names gives no certificate for a host.
func (in Ingresses) unusableSecret(t *table.TLSEntry, host string) model.Finding {
	name := explain.ParseObjectName(t.Secret)
	d := model.Finding{
		Code: model.CertificateMissing,
		Text: fmt.Sprintf("Secret %s is missing, or has no usable certificate", name),
		Fix: fmt.Sprintf("create Secret %s of type kubernetes.io/tls in namespace %s, that of the Ingress", name.Name,
			name.Namespace),
	}
	if i := in.Snapshot.Ingress(t.Source.ObjectName); i != nil {
		at := slices.IndexFunc(i.TLS, func(e model.IngressTLS) bool { return e.Secret == name.Name && e.Certificate != nil })
		if at >= 0 {
			return wrongSecret(t.Secret, i.TLS[at].Certificate, host)
		}
	}
	return d
}
