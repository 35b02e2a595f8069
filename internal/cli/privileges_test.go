package cli

import "testing"

func TestTheHintToUseRootKeepsAllArguments(t *testing.T) {
	got := sudoCommandLine([]string{"up", "--nodes=1", "--state-dir", "/Bob's $HOME", ""})
	if want := `sudo minato up --nodes=1 --state-dir '/Bob'\''s $HOME' ''`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
