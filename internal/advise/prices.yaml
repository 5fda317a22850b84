# Monthly list prices without VAT. Servers include an IPv4 address.
# Servers and bucket: MoveInfra's eu-cloud-prices (CC BY 4.0) of the date below.
# Volumes: Hetzner's pricing API on 2026-05-27, as quoted in devantler-tech/platform, commit cb791c6.
provider: Hetzner Cloud
date: 2026-10-28
currency: EUR
servers: # list only types with enough CPU and memory; advise chooses by disk size
  - {name: cpx32, disk_gb: 160, monthly: 35.99}
  - {name: cpx42, disk_gb: 320, monthly: 69.99}
  - {name: cpx52, disk_gb: 480, monthly: 100.99}
  - {name: cpx62, disk_gb: 640, monthly: 130.49}
volume_per_gb: 0.0572
volume_max_gb: 10240
bucket_per_gb: 0.00635
bucket_minimum: 6.49
put_per_1000: 0 # PUT and LIST requests; Amazon S3 Standard charges 0.005 USD
get_per_1000: 0 # Amazon S3 Standard charges 0.0004 USD
