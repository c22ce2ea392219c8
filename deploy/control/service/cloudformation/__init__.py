"""CloudFormation for DSQL's resource types. Each module imports only those to its right.

api (requests) ─▶ runner (steps) ─▶ stacks (records and plans) ─▶ resources (DSQL's calls), templates
"""
