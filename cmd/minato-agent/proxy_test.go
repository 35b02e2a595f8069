package main

import (
	"encoding/json"
	"flag"
	"io"
	"strings"
	"testing"

	"minato/internal/model"
)

func TestSettingsOfKubeProxy(t *testing.T) {
	for args, want := range map[string]string{
		"":                                   "{}",
		"--masquerade-all=false":             `{"masqueradeAll":false}`,
		"--cluster-cidr=10.0.0.0/8,fd00::/8": `{"clusterCIDRs":["10.0.0.0/8","fd00::/8"]}`,
		"--masquerade-all":                   `{"masqueradeAll":true}`,
		"--nodeport-addresses=10.1.2.3/8":    `{"nodePortAddresses":{"ranges":["10.0.0.0/8"]}}`,

		"--nodeport-addresses=primary --nodeport-addresses=10.0.0.0/8": `{"primary":true,"ranges":["10.0.0.0/8"]}`,
		"--nodeport-addresses=10.0.0.1":                                `"10.0.0.1" is neither`,
		"--detect-local-mode=clustercidr":                              "unknown mode",
		"--detect-local-mode=BridgeInterface":                          "needs pod-bridge-interface",

		"--detect-local-mode=InterfaceNamePrefix --pod-interface-name-prefix=cali*":   "matches no interface",
		"--detect-local-mode=BridgeInterface --pod-bridge-interface=0123456789abcdef": "matches no interface",
	} {
		var s model.KubeProxySettings
		fs := flag.NewFlagSet("", flag.ContinueOnError)
		fs.SetOutput(io.Discard)
		addProxyFlags(fs, &s)
		err := fs.Parse(strings.Fields(args))
		if err == nil {
			err = s.Validate()
		}
		got, _ := json.Marshal(s)
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), want) {
			t.Errorf("%s: %s, want %s", args, got, want)
		}
	}
}
