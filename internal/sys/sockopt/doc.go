// Package sockopt sets socket options that only some operating systems have.
package sockopt
