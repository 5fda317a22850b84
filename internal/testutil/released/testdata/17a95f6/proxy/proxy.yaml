# The credential web for `holdfast proxy`. Keep this file secret.
# To revoke it, run on a member: holdfast proxy revoke web
format: 1
cluster: "test"
agents:
  - "127.33.1.1:11051"
  - "127.33.1.2:11051"
  - "127.33.1.4:11051"
token: hfp_XYKMPPBS3FHGYCVTASP56W3I3Q
ca: |
  -----BEGIN CERTIFICATE-----
  MIIBijCCATGgAwIBAgIUIXsqigG9nb5w/jIyuRQf6wJjdacwCgYIKoZIzj0EAwIw
  IjEgMB4GA1UEAxMXdGVzdCByZWdpc3RlciBhdXRob3JpdHkwHhcNMjYxMjI2MTgw
  NjQyWhcNMzYxMjIzMTkwNjQyWjAiMSAwHgYDVQQDExd0ZXN0IHJlZ2lzdGVyIGF1
  dGhvcml0eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABAbe756Q0AzBA0XY6p8d
  6LACvJ2ENwR7utr2GKXAnocn15CoPpqF4uIJktfJMfdILCSy8+aylfrrn9+kc8xq
  HKijRTBDMA4GA1UdDwEB/wQEAwICBDASBgNVHRMBAf8ECDAGAQH/AgEAMB0GA1Ud
  DgQWBBR1APcoZw4PtuyQ0KUgbP/2D7uK1DAKBggqhkjOPQQDAgNHADBEAiAgJAyG
  aGLj/BxEaMTGVxbDUoGiA8Np15D/nVmqeaAh/wIgdkpwd6ZX+YAdsHTVhkSg7YQ5
  3yjVTDg27rax7/+mP8g=
  -----END CERTIFICATE-----

# Flags override these settings.
listen: 127.0.0.1:6432
# pool: true                      # pool transactions with PgBouncer
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
