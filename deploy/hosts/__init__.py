"""`boreal fleet deploy`: deploys a cluster to the operator's own machines over SSH, from one inventory file."""
