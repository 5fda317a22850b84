# The credential web for `holdfast proxy`. Keep this file secret.
# To revoke it, run on a member: holdfast proxy revoke web
format: 1
cluster: "test"
agents:
  - "127.187.1.1:14861"
  - "127.187.1.2:14861"
  - "127.187.1.4:14861"
token: hfp_WNHX4VXGIWU4QFW7BG5BQLR3ER
ca: |
  -----BEGIN CERTIFICATE-----
  MIIBizCCATGgAwIBAgIUFFJ2LVR+9zYz4H1rFY+bwtXqjokwCgYIKoZIzj0EAwIw
  IjEgMB4GA1UEAxMXdGVzdCByZWdpc3RlciBhdXRob3JpdHkwHhcNMjcwMTA4MDkw
  NjA4WhcNMzcwMTA1MTAwNjA4WjAiMSAwHgYDVQQDExd0ZXN0IHJlZ2lzdGVyIGF1
  dGhvcml0eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABDe7OvbaSjxLr0ICd4K1
  XewMjoUmRYxPKV2xiShlmaHOQp8P0t8JBnTnbYoogX4XEnuheRAKJU+dKnu7337j
  EVyjRTBDMA4GA1UdDwEB/wQEAwICBDASBgNVHRMBAf8ECDAGAQH/AgEAMB0GA1Ud
  DgQWBBQLpRMBxMiiw7a29WxIWl6F7NncSjAKBggqhkjOPQQDAgNIADBFAiEArdq7
  A7Z55maBXIXwQh+IvHcqi1nvc1AAqa7cagQUCFICIFxjEmsRfiFZFg1HfK0yd/vR
  KBQmk7RwqMM/szjk9sgR
  -----END CERTIFICATE-----

# Flags override these settings.
listen: 127.0.0.1:6432
# pool: true                      # keep sessions through switchovers
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
