version: "2"
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - bodyclose
    - errorlint
    - gocritic
    - misspell
    - nilerr
    - noctx
    - revive
    - sloglint
    - unconvert
    - unparam
    - usestdlibvars
    - wastedassign
  settings:
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - (*os.File).Close # on files that were only read
    errorlint:
      errorf: false # a last error is told, not wrapped, beside the one that matters
    revive:
      rules:
        - name: error-return
        - name: error-naming
        - name: errorf
        - name: indent-error-flow
        - name: receiver-naming
        - name: superfluous-else
        - name: unreachable-code
    sloglint:
      no-mixed-args: false
      forbidden-keys: [err] # an error is logged under "error"
    staticcheck:
      checks: ["all", "-ST1000"]
  exclusions:
    rules:
      - path: _test\.go
        linters: [noctx, unparam, revive, gocritic]
formatters:
  enable:
    - gofmt
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
