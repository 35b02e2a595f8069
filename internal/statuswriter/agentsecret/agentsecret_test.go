package agentsecret

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"minato/internal/model"
	"minato/internal/statuswriter"
)

// fixed is a Source that has read an empty cluster.
type fixed struct{}

func (fixed) Current() *model.Snapshot {
	s := model.EmptySnapshot()
	s.Complete = true
	return s
}

func (fixed) Subscribe() (<-chan struct{}, func()) { return nil, func() {} }

func TestTheSecretGetsItsValuesAndKeepsThemWhenItIsReplaced(t *testing.T) {
	for title, c := range map[string]struct{ installed, stored, want string }{
		"a new installation":        {},
		"a restart":                 {stored: "stored", want: "stored"},
		"the key of an older chart": {installed: "old", stored: "stored", want: "old"},
	} {
		t.Run(title, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				system := func(name, key, text string) *corev1.ConfigMap {
					return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: name},
						Data: map[string]string{key: text}}
				}
				meta := metav1.ObjectMeta{Namespace: "own", Name: secretName}
				client := fake.NewClientset(&corev1.Secret{ObjectMeta: meta,
					Data: map[string][]byte{heartbeatKey: []byte(c.stored)}},
					system("kubeadm-config", "ClusterConfiguration", "controlPlaneEndpoint: api.test\r\n"),
					system("kube-proxy", "kubeconfig.conf",
						"{apiVersion: v1, kind: Config, clusters: [{name: a, cluster: {server: 'https://[fd00::1]'}}]}"))
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				k := &Writer{API: statuswriter.API{Client: client, Source: fixed{}, Log: slog.New(slog.DiscardHandler)},
					Namespace: "own", HeartbeatKey: []byte(c.installed)}
				go func() { _ = k.Run(ctx) }()
				mount := func() (key string, names []string) {
					synctest.Wait()
					o, err := client.CoreV1().Secrets("own").Get(ctx, secretName, metav1.GetOptions{})
					dir := t.TempDir()
					if err == nil {
						err = os.WriteFile(filepath.Join(dir, apiNamesKey), o.Data[apiNamesKey], 0o600)
					}
					if err != nil {
						t.Fatal(err)
					}
					_, names = Dir(dir).ReadAPIServers()
					return string(o.Data[heartbeatKey]), names
				}
				key, names := mount()
				if c.want != "" && key != c.want || c.want == "" && len(key) < 32 ||
					!slices.Equal(names, []string{"[fd00::1]:443", "api.test:6443"}) {
					t.Fatalf("the key is %q, and the names are %q", key, names)
				}
				if _, err := client.CoreV1().Secrets("own").Update(ctx, &corev1.Secret{ObjectMeta: meta},
					metav1.UpdateOptions{}); err != nil {
					t.Fatal(err)
				}
				if again, more := mount(); again != key || !slices.Equal(more, names) {
					t.Errorf("after the Secret was emptied, the key is %q, and the names are %q", again, more)
				}
			})
		})
	}
}
