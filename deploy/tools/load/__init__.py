"""The Locust workloads of `boreal load`. Importing one of these modules patches the whole process for gevent."""
