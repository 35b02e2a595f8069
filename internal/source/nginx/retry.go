package nginx

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// readRetryPolicy reads the conditions for retrying a request on another backend. r.Policy.MaxAttempts must already be
// set.
func (r *reader) readRetryPolicy() {
	const name = "proxy-next-upstream"
	conditions := strings.Fields(cmp.Or(r.getString(name), "error timeout"))
	retry := model.RetryPolicy{
		Attempts:         cmp.Or(r.Policy.MaxAttempts, 3) - 1, // the number of retries, without the first try
		NginxSemantics:   true,
		Timeout:          r.getSeconds(name + "-timeout"),
		NoRetryOnError:   !slices.Contains(conditions, "error"),
		NoRetryOnTimeout: !slices.Contains(conditions, "timeout"),
	}
	if r.takenOverClass != nil {
		retry.AnyMethod = r.takenOverClass.retryAnyMethod
	}

	for _, condition := range conditions {
		switch condition {
		case "off":
			r.Policy.MaxAttempts = 1
			return
		case "error", "timeout", "invalid_header": // already handled above; an invalid response counts as an error
		case "non_idempotent":
			retry.AnyMethod = true
		case "http_403", "http_404", "http_429", "http_500", "http_502", "http_503", "http_504":
			status, _ := strconv.Atoi(strings.TrimPrefix(condition, "http_"))
			retry.Codes = append(retry.Codes, status)
		default:
			r.reportProblem(name, "%.30q is not a condition of nginx", condition)
			return
		}
	}

	differsFromDefault := len(retry.Codes) > 0 || retry.AnyMethod || retry.NoRetryOnError || retry.NoRetryOnTimeout ||
		retry.Timeout > 0
	if differsFromDefault {
		r.Policy.Retry = &retry
	}
}
