package run

import (
	"bytes"
	"context"
	"errors"
	"time"

	"minato/internal/apply/status"
	"minato/internal/cluster/kubeconfig"
)

// watchCertificates writes renewed client certificates to the kubeconfigs, and reports expiring or unusable
// certificates on the status board.
func (r *runner) watchCertificates(ctx context.Context) error {
	api := r.api.Load()
	var writtenCert []byte
	for {
		var findings []status.Observation
		interval := time.Second
		if warning, err := api.CheckCertificates(); err != nil {
			findings = append(findings, status.Observation{Subsystem: "certificates", Text: err.Error(), Broken: true})
		} else if warning != "" {
			findings = append(findings, status.Observation{Subsystem: "certificates", Text: warning})
		}

		for _, warning := range api.ClientExpiryWarnings() {
			findings = append(findings, status.Observation{Subsystem: "certificates", Text: warning})
		}

		// Write the admin certificate to the kubeconfigs if it has changed. After a failure, retry less often.
		cert, key := api.AdminKeyPair()
		if !bytes.Equal(cert, writtenCert) {
			err := kubeconfig.UpdateClientCert(r.inst.KubeconfigPath(), r.inst.KubeContext(), cert, key)
			if r.cfg.Kubeconfig != "" {
				err = errors.Join(err, kubeconfig.UpdateClientCert(r.cfg.Kubeconfig, r.inst.KubeContext(), cert, key))
			}
			if err == nil {
				writtenCert = cert
			} else {
				interval = 10 * time.Second
				findings = append(findings, status.Observation{
					Subsystem: "certificates",
					Text:      "a kubeconfig lacks the renewed certificate: " + err.Error(),
				})
			}
		}

		r.statusBoard.SetFindings("certificates", findings...)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(interval):
		}
	}
}
