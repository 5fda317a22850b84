package bucket

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/aws/smithy-go"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// For up to an hour, Hetzner refuses up to 30 % of the valid requests for a new bucket or key. At
// that rate, 4 requests in a billion use up these attempts. The pauses add up to 1.2 s.
const (
	refusalAttempts = 16
	refusalPause    = 10 * time.Millisecond // times the number of refusals so far

	newBucketHint = "; at Hetzner, a new bucket or key can take an hour to work"
)

// messageOf returns the store's own explanation, or "". The SDK has a placeholder for a missing one.
func messageOf(api smithy.APIError) string {
	if api.ErrorMessage() == "UnknownError" {
		return ""
	}
	return api.ErrorMessage()
}

// mayBeSpurious reports whether a new bucket may give this answer to a valid request.
func mayBeSpurious(err error) bool {
	api, ok := errors.AsType[smithy.APIError](err)
	if !ok {
		return false
	}
	switch api.ErrorCode() {
	case "AccessDenied":
		return messageOf(api) == ""
	case "NoSuchBucket", http.StatusText(http.StatusForbidden): // the latter has no body, as for HEAD
		return true
	}
	return false
}

// repeatRefused repeats a request whose refusal may be spurious. A refused request had no effect,
// so it still takes effect at most once.
func repeatRefused[T any](ctx context.Context, request func() (T, error)) (T, error) {
	out, err := request()
	for n := 1; n < refusalAttempts && mayBeSpurious(err); n++ {
		refusal, _ := errors.AsType[smithy.APIError](err)
		wait.Sleep(ctx, time.Duration(n)*refusalPause)
		out, err = request()
		if err != nil && ctx.Err() != nil {
			return out, fmt.Errorf("%w, after the answer %s", ctx.Err(), refusal.ErrorCode())
		}
	}
	return out, err
}
