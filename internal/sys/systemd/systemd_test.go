package systemd

import "testing"

func TestAServiceOfTheSystemIsNoLogin(t *testing.T) {
	for cgroups, want := range map[string]bool{
		"0::/user.slice/user-1000.slice/session-3.scope\n":                            true,
		"0::/user.slice/user-1000.slice/user@1000.service/app.slice/terminal.scope\n": true,
		"2:cpu:/\n1:name=systemd:/user.slice/user-0.slice/session-1.scope\n":          true,
		"0::/system.slice/minato.service\n":                                           false,
	} {
		if isUserSlice(cgroups) != want {
			t.Errorf("%q: want %v", cgroups, want)
		}
	}
}
