// Package bearer checks the token of an HTTP request. An empty token allows every request.
package bearer

import (
	"crypto/subtle"
	"net/http"
	"strings"
)

// Allows reports whether the Authorization header of r has the token, with or without "Bearer ".
func Allows(token string, r *http.Request) bool {
	given := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	return token == "" || subtle.ConstantTimeCompare([]byte(given), []byte(token)) == 1
}

// Require answers 401 to a request without the token, and passes the others to next.
func Require(token string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !Allows(token, r) {
			http.Error(w, "missing or wrong token: send Authorization: Bearer TOKEN", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}
