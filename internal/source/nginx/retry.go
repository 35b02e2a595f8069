package nginx

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"minato/internal/model"
)

// readRetryPolicy reads when a request goes to another backend. Tries must be read before.
func (r *reader) readRetryPolicy() {
	const name = "proxy-next-upstream"
	words := strings.Fields(cmp.Or(r.getString(name), "error timeout"))
	within := time.Duration(r.getInt(name+"-timeout", maxSeconds, 0)) * time.Second
	retry := model.RetryPolicy{
		Attempts:       cmp.Or(r.Policy.MaxAttempts, 3) - 1,
		NginxSemantics: true,
		Timeout:        within,
		NoErrors:       !slices.Contains(words, "error"),
		NoTimeouts:     !slices.Contains(words, "timeout"),
	}
	if r.class != nil {
		retry.AnyMethod = r.class.retryAnyMethod
	}

	for _, word := range words {
		switch word {
		case "off":
			r.Policy.MaxAttempts = 1
			return
		case "error", "timeout", "invalid_header": // an invalid response counts as an error
		case "non_idempotent":
			retry.AnyMethod = true
		case "http_403", "http_404", "http_429", "http_500", "http_502", "http_503", "http_504":
			status, _ := strconv.Atoi(strings.TrimPrefix(word, "http_"))
			retry.Codes = append(retry.Codes, status)
		default:
			r.reportProblem(name, "%.30q is not a condition of nginx", word)
			return
		}
	}

	if len(retry.Codes) > 0 || retry.AnyMethod || retry.NoErrors || retry.NoTimeouts || retry.Timeout > 0 {
		r.Policy.Retry = &retry
	}
}
