package incluster

import (
	"net/url"
	"os/exec"
	"strings"
	"testing"

	"minato/internal/inspect/liveprobe"
)

func TestTheScriptSkipsInterimAnswersAndKeepsLongCookies(t *testing.T) {
	functions, _, _ := strings.Cut(probeScript, "\nbusybox nc --help")
	cookie := "s=" + strings.Repeat("x", 1000)
	sh := exec.CommandContext(t.Context(), "bash", "-c", functions+"\nanswer; echo end")
	sh.Stdin = strings.NewReader("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" +
		"HTTP/1.1 302 Found\r\nLocation: /next\r\nSet-Cookie: " + cookie + "\r\n\r\n")
	output, err := sh.Output()
	if err != nil {
		t.Fatal(err)
	}
	seen, err := parseScriptOutput(liveprobe.Steps{URL: &url.URL{Scheme: "http"}}, string(output))
	if err != nil || seen.HTTPStatus != 302 || seen.Location != "/next" || strings.Join(seen.Cookies, "") != cookie {
		t.Errorf("got %+v, %v", seen, err)
	}
}
