# The credential web for `holdfast proxy`. Keep this file secret.
# To revoke it, run on a member: holdfast proxy revoke web
format: 1
cluster: "test"
agents:
  - "127.247.2.1:10428"
  - "127.247.2.2:10428"
  - "127.247.2.4:10428"
token: hfp_47DFZODL2CBDKQN3L53YEDICU2
ca: |
  -----BEGIN CERTIFICATE-----
  MIIBizCCATGgAwIBAgIUILVYdeEsZD4DwtUi/trBhMnAIngwCgYIKoZIzj0EAwIw
  IjEgMB4GA1UEAxMXdGVzdCByZWdpc3RlciBhdXRob3JpdHkwHhcNMjcwMTA1MDE1
  MzI5WhcNMzcwMTAyMDI1MzI5WjAiMSAwHgYDVQQDExd0ZXN0IHJlZ2lzdGVyIGF1
  dGhvcml0eTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABEfVp2fQ8zbIhLzyGlDm
  b3T7U5Sqg0gJ+AGuGH1WVyzWdJeFl1WVXEe4xgDC8zf32HZrXB5A7cY9ukP8LdhV
  b/mjRTBDMA4GA1UdDwEB/wQEAwICBDASBgNVHRMBAf8ECDAGAQH/AgEAMB0GA1Ud
  DgQWBBQWt71h48MjUFTyebSGSZY9T4IxdjAKBggqhkjOPQQDAgNIADBFAiA4bT3l
  IdwdBq6Oeuy/hgtEXL4x9R7sdP9p6KWzr9/zsQIhAKSuwmbsxzFOrvB/8eheWqso
  pzfnBLZZ+JBLsiVFVjRD
  -----END CERTIFICATE-----

# Flags override these settings.
listen: 127.0.0.1:6432
# pool: true                      # keep sessions through switchovers
# direct_listen: 127.0.0.1:6433   # with pool: unpooled, for LISTEN and migrations
# read_listen: 127.0.0.1:6434     # a standby
# http:
#   listen: 127.0.0.1:7481        # /health and /metrics
