# The credential web for `holdfast proxy`. Keep this file secret.
# To revoke it, run on a member: holdfast proxy revoke web
format: 1
cluster: "test"
agents:
  - "127.162.5.1:17401"
  - "127.162.5.2:17401"
  - "127.162.5.4:17401"
token: hfp_UXWFLBXDH5SIAYYGNAPLHNVVOI
ca: |
  -----BEGIN CERTIFICATE-----
  MIIBjDCCATGgAwIBAgIUbBYCs93vFnGNeXhRmSJtrlTwJdwwCgYIKoZIzj0EAwIw
  IjEgMB4GA1UEAxMXdGVzdCByZWdpc3RlciBhdXRob3JpdHkwHhcNMjcwMTAzMDky
  NDM1WhcNMzYxMjMxMTAyNDM1WjAiMSAwHgYDVQQDExd0ZXN0IHJlZ2lzdGVyIGF1
  dGhvcml0eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABIREcbX95LLEdateSSzZ
  Pzfl6i16OcsRDQZC4ETB6rVUN7N0dniwsWttEycODuPsbB/4bXyIBiFOFveJDeD/
  uDSjRTBDMA4GA1UdDwEB/wQEAwICBDASBgNVHRMBAf8ECDAGAQH/AgEAMB0GA1Ud
  DgQWBBTvVsBYdwKd019UwRdQDJgnNqNqMzAKBggqhkjOPQQDAgNJADBGAiEA2PiN
  ka760Gm+kKmjm6sL3zfpxoUPhoY+Lunbwb9G4pECIQDadWGL0Q5xkW6Cfc2BfiTP
  7y15Wn46ZrhS+2YPTSr/IQ==
  -----END CERTIFICATE-----

# Flags override these settings.
listen: 127.0.0.1:6432
# pool: true                      # keep sessions through switchovers
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
