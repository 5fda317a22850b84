# The credential web for `holdfast proxy`. Keep this file secret.
# To revoke it, run on a member: holdfast proxy revoke web
format: 1
cluster: "test"
agents:
  - "127.53.2.1:12228"
  - "127.53.2.2:12228"
  - "127.53.2.4:12228"
token: hfp_VZH2XLXPZJUNZBTPTAON5XKSZY
ca: |
  -----BEGIN CERTIFICATE-----
  MIIBijCCATGgAwIBAgIUHJZ83vUOybUfOmRh9aQglsrsL0EwCgYIKoZIzj0EAwIw
  IjEgMB4GA1UEAxMXdGVzdCByZWdpc3RlciBhdXRob3JpdHkwHhcNMjYxMjI5MjA0
  MjM5WhcNMzYxMjI2MjE0MjM5WjAiMSAwHgYDVQQDExd0ZXN0IHJlZ2lzdGVyIGF1
  dGhvcml0eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABBL0p3OopNT1Rh/n1DqD
  +lGCTFyaqHcFQXk8Iz2GVz0w5f+o37zUsHPW9dA1Y/203M8EG7pb3mxZNT2g1jKD
  6cKjRTBDMA4GA1UdDwEB/wQEAwICBDASBgNVHRMBAf8ECDAGAQH/AgEAMB0GA1Ud
  DgQWBBRLWXbKwa13mScCqXmxcfTYzsC5ejAKBggqhkjOPQQDAgNHADBEAiB33MDW
  Uvn6pJMZnL19kh+HdCJtzgPtqLGMwtVFS582VQIgbM8ez5loPxs6R7sS6g61Esp0
  stynLet8Pohf7Yj3VkQ=
  -----END CERTIFICATE-----

# Flags override these settings.
listen: 127.0.0.1:6432
# pool: true                      # pool transactions with PgBouncer
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
