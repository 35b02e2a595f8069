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

// DiagnoseExpiry returns a finding if the certificate has expired, and the zero Finding otherwise. description names
// the certificate in the message.
func (c *Cluster) DiagnoseExpiry(certificate *model.Certificate, description string) model.Finding {
	if c.Now.After(certificate.NotAfter) && !certificate.NotAfter.IsZero() {
		return explain.ExpiredCertificateFinding(description, certificate.NotAfter)
	}
	return model.Finding{}
}

// IsIPAddress reports whether host is an IP address. Such a host cannot be checked against a certificate, because the
// model keeps only a certificate's DNS names.
func IsIPAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// DiagnoseCertificate explains why clients reject the certificate that the Ingress proxy presents for host. The finding
// is empty if they may accept it. ing is the Ingress with the matching rule. entry, defaultCert and ing may be nil.
func (in Ingresses) DiagnoseCertificate(host string, entry *table.TLSEntry, defaultCert *model.Certificate,
	ing *model.Ingress) (finding model.Finding) {
	switch {
	case entry != nil && entry.Certificate != nil && (entry.Certificate.Covers(host) || IsIPAddress(host)):
		return in.DiagnoseExpiry(entry.Certificate, "the certificate in Secret "+entry.Secret)
	case entry != nil && entry.Certificate != nil:
		return wrongHostFinding(entry.Secret, entry.Certificate, host)
	case defaultCert != nil && (defaultCert.Covers(host) || IsIPAddress(host)):
		return in.DiagnoseExpiry(defaultCert, "the default certificate")
	case (entry == nil || entry.Secret == "") && passthroughFix(ing) != "":
		finding = model.Finding{Text: "TLS for " + host + " is not passed through to the backend", Fix: passthroughFix(ing)}
	case entry == nil:
		finding = model.Finding{
			Text: "no Ingress has TLS for " + host,
			Fix:  "add " + host + " to spec.tls of the Ingress, with a Secret that has a certificate for it",
		}
		if ing != nil && len(ing.TLS) > 0 && len(ing.TLS[0].Hosts) > 0 {
			finding.Text = fmt.Sprintf("spec.tls of Ingress %s names %s, not %s", ing.Name,
				explain.JoinFirstThree(ing.TLS[0].Hosts, ", "), host)
		}
	case entry.Secret == "":
		finding = model.Finding{
			Text: fmt.Sprintf("spec.tls of %s names no Secret", entry.Source),
			Fix:  "set secretName to a Secret with a certificate for " + host,
		}
		finding = cmp.Or(in.diagnoseSplitTLSEntry(entry, host), finding)
	default:
		finding = in.diagnoseUnusableSecret(entry, host)
	}

	finding.Text += ", so the proxy shows its default certificate"
	return finding
}

// diagnoseSplitTLSEntry detects a stray dash in the YAML of spec.tls, which puts hosts and secretName into separate
// entries.
func (in Ingresses) diagnoseSplitTLSEntry(t *table.TLSEntry, host string) (finding model.Finding) {
	ing := in.Snapshot.Ingress(t.Source.ObjectName)
	if ing == nil {
		return finding
	}

	index := slices.IndexFunc(ing.TLS, func(e model.IngressTLS) bool { return len(e.Hosts) == 0 && e.Secret != "" })
	if index >= 0 {
		finding.Text = fmt.Sprintf("spec.tls of %s has %s and Secret %s in two separate entries", t.Source, host,
			ing.TLS[index].Secret)
		finding.Fix = "remove the stray dash, so that hosts and secretName are in one entry"
	}
	return finding
}

func wrongHostFinding(name string, c *model.Certificate, host string) model.Finding {
	return model.Finding{
		Text: fmt.Sprintf("the certificate in Secret %s is for %s, not for %s", name, explain.SummarizeList(c.Names), host),
		Fix:  "put a certificate for " + host + " into that Secret",
	}
}

// diagnoseUnusableSecret explains why the Secret named by an Ingress provides no certificate for host.
func (in Ingresses) diagnoseUnusableSecret(t *table.TLSEntry, host string) model.Finding {
	name := explain.ParseObjectName(t.Secret)
	finding := model.Finding{
		Code: model.CertificateMissing,
		Text: fmt.Sprintf("Secret %s is missing, or has no usable certificate", name),
		Fix: fmt.Sprintf("create Secret %s of type kubernetes.io/tls in namespace %s, that of the Ingress", name.Name,
			name.Namespace),
	}
	// The Secret may hold a valid certificate, but for other hosts.
	if ing := in.Snapshot.Ingress(t.Source.ObjectName); ing != nil {
		index := slices.IndexFunc(ing.TLS, func(e model.IngressTLS) bool {
			return e.Secret == name.Name && e.Certificate != nil
		})
		if index >= 0 {
			return wrongHostFinding(t.Secret, ing.TLS[index].Certificate, host)
		}
	}
	return finding
}
