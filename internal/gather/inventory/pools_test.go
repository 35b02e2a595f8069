package inventory

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

func TestAPeerCountsAlthoughItsSecretIsNotRead(t *testing.T) {
	var all []Object
	for _, text := range []string{
		"apiVersion: metallb.io/v1beta1, kind: IPAddressPool, spec: {addresses: [203.0.113.0/24]}",
		"apiVersion: metallb.io/v1beta1, kind: BGPAdvertisement",
		"apiVersion: metallb.io/v1beta2, kind: BGPPeer, " +
			"spec: {myASN: 1, peerASN: 2, peerAddress: 192.0.2.1, passwordSecret: {name: md5}}",
	} {
		var u unstructured.Unstructured
		if err := yaml.Unmarshal([]byte("{metadata: {namespace: lb, name: a}, "+text+"}"), &u); err != nil {
			t.Fatal(err)
		}
		all = append(all, &u)
	}
	i, err := FromObjects(t.Context(), all, nil)
	if err != nil {
		t.Fatal(err)
	}
	if l := i.Snapshot.LoadBalancing; len(l.Peers) != 1 || !l.Pools[0].IsBGPOnly() || len(l.Notes) > 0 {
		t.Errorf("got %+v", l)
	}
}
