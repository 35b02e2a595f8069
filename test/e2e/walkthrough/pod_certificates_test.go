//go:build linux

package walkthrough

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	certificatesv1 "k8s.io/api/certificates/v1"

	"minato/test/kit/poll"
	"minato/test/kit/world"
)

const podWithCertificates = `
{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {terminationGracePeriodSeconds: 1,
 containers: [{name: c, image: busybox, command: [sh, -c, "until rm /tmp/end; do sleep 0.2; done"],
   volumeMounts: [{name: v, mountPath: /v}]}],
 volumes: [{name: v, projected: {sources: [
   {clusterTrustBundle: {signerName: kubernetes.io/kube-apiserver-serving, labelSelector: {}, path: ca}},
   {podCertificate: {signerName: example.com/s, keyType: ED25519, credentialBundlePath: both}}]}}]}}`

// signPod answers the one PodCertificateRequest, and returns the certificate.
func signPod(t *testing.T, w *world.World) string {
	var all certificatesv1.PodCertificateRequestList
	poll.OK(t, func() error {
		if json.Unmarshal([]byte(w.Kubectl(t, "get", "podcertificaterequests", "-o=json")), &all); len(all.Items) != 1 {
			return fmt.Errorf("there are %d requests", len(all.Items))
		}
		return nil
	})
	request, err := x509.ParseCertificateRequest(all.Items[0].Spec.StubPKCS10Request)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now().UTC()
	_, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotBefore: now, NotAfter: now.Add(2 * time.Hour)}
	signed, err := x509.CreateCertificate(rand.Reader, template, template, request.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	chain := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}))
	after := func(hours time.Duration) string { return now.Add(hours * time.Hour).Format(time.RFC3339) }
	w.Kubectl(t, "patch", "podcertificaterequest", all.Items[0].Name, "--subresource=status", "--type=merge", "-p",
		fmt.Sprintf(`status: {certificateChain: %q, notBefore: %q, beginRefreshAt: %q, notAfter: %q, conditions: `+
			`[{type: Issued, status: "True", reason: Test, lastTransitionTime: %[2]q}]}`, chain, after(0), after(1), after(2)))
	return strings.TrimSpace(chain)
}

func TestTheKindsOfKubernetes137AreServed(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Images: []string{"busybox"}, Up: []string{"--nodes", "1"}})
	ca := strings.TrimSpace(w.Kubectl(t, "get", "configmap", "kube-root-ca.crt", `-o=jsonpath={.data.ca\.crt}`))

	t.Run("a pod keeps its certificate while the signer is silent", func(t *testing.T) {
		createAll(t, w, "default", podWithCertificates)
		certificate := signPod(t, w)
		w.Kubectl(t, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s")
		mustVerb(t, w, "up", "--replace", "--detach")
		w.Verb("kubectl", "exec", "p", "--", "touch", "/tmp/end") // the container may end before the command
		w.Kubectl(t, "wait", "--for=jsonpath={.status.containerStatuses[0].restartCount}=1", "pod/p", "--timeout=60s")
		w.Kubectl(t, "wait", "--for=condition=Ready", "pod/p", "--timeout=60s")
		wantText(t, w.Kubectl(t, "exec", "p", "--", "cat", "/v/ca", "/v/both"), ca, "PRIVATE KEY-----\n"+certificate)
	})
	t.Run("only who may attest publishes the anchors of a signer", func(t *testing.T) {
		w.Kubectl(t, "create", "clusterrole", "bundles", "--verb=create", "--resource=clustertrustbundles")
		w.Kubectl(t, "create", "clusterrolebinding", "bundles", "--clusterrole=bundles", "--user=u")
		file := filepath.Join(t.TempDir(), "bundle.yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, "---\n{apiVersion: certificates.k8s.io/v1, kind: ClusterTrustBundle, "+
			"metadata: {name: 'example.com:s:a'}, spec: {signerName: example.com/s, trustBundle: %q}}", ca), 0o600); err != nil {
			t.Fatal(err)
		}
		wantText(t, w.Verb("kubectl", "--as=u", "create", "-f", file).Stderr, "not permitted to attest")
	})
	t.Run("a migration ends without a watch cache", func(t *testing.T) {
		createAll(t, w, "default", "{apiVersion: storagemigration.k8s.io/v1, kind: StorageVersionMigration, "+
			"metadata: {name: m}, spec: {resource: {group: rbac.authorization.k8s.io, resource: roles}}}")
		w.Kubectl(t, "wait", "--for=condition=Succeeded", "storageversionmigration/m", "--timeout=60s")
	})
}
