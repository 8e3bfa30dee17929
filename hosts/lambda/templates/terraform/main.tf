# Dayfly on AWS Lambda: a function whose execution environments are the replicas, a function URL,
# and a schedule that keeps replicas awake if they need that.
#
#   cargo xtask package lambda
#   cd hosts/lambda/templates/terraform && terraform init && terraform apply -var broker_secret=dayfly-broker
#
# See docs/guides/lambda.md for broker setup, the schedule's guarantees, and costs.

terraform {
  required_version = ">= 1.5"

  required_providers {
    aws = {
      source = "hashicorp/aws"
      # Earlier versions do not support `invoked_via_function_url`.
      version = ">= 6.28"
    }
  }
}

locals {
  zip = coalesce(var.zip, "${path.module}/../../../../target/lambda/dayfly-lambda-${var.architecture}.zip")
}

# Terraform copies these secrets into its state. Restrict access to the state as you do for the
# secrets.
data "aws_secretsmanager_secret_version" "broker" {
  secret_id = var.broker_secret
}

data "aws_secretsmanager_secret_version" "token_keys" {
  count     = var.token_keys_secret == "" ? 0 : 1
  secret_id = var.token_keys_secret
}

data "aws_secretsmanager_secret_version" "cluster_keys" {
  count     = var.cluster_keys_secret == "" ? 0 : 1
  secret_id = var.cluster_keys_secret
}

resource "aws_lambda_function" "replica" {
  function_name    = var.name
  filename         = local.zip
  source_code_hash = filebase64sha256(local.zip)
  runtime          = "provided.al2023"
  handler          = "bootstrap"
  architectures    = [var.architecture]
  memory_size      = var.memory_mib
  role             = aws_iam_role.replica.arn

  # The maximum wake_seconds plus time for a graceful shutdown. An invocation returns as soon as the
  # replica is ready to be frozen, so it does not run for the full timeout.
  timeout = 180

  # -1 means no limit.
  reserved_concurrent_executions = var.concurrency

  dynamic "vpc_config" {
    for_each = length(var.subnet_ids) == 0 ? [] : [1]

    content {
      subnet_ids         = var.subnet_ids
      security_group_ids = var.security_group_ids
    }
  }

  # Lambda checks the role's access to the network when it creates the function.
  depends_on = [aws_iam_role_policy_attachment.network]

  environment {
    variables = {
      DAYFLY_BROKER    = data.aws_secretsmanager_secret_version.broker.secret_string
      DAYFLY_CLUSTER   = var.cluster
      DAYFLY_CONFIRM   = var.confirm
      DAYFLY_DATA      = var.data_bucket == "" ? "" : "s3://${var.data_bucket}/dayfly"
      DAYFLY_LINGER    = var.linger
      DAYFLY_STORE_MIB = tostring(var.store_mib)

      DAYFLY_BROKER_LOG    = var.broker_log == null ? "" : tostring(var.broker_log)
      DAYFLY_TRIGGER_HOSTS = join(",", var.trigger_hosts)

      DAYFLY_BROKER_LOG_MIB    = var.broker_log_mib
      DAYFLY_INBOX_MIB         = var.inbox_mib
      DAYFLY_RETENTION         = var.retention
      DAYFLY_QUEUE_TYPE        = var.queue_type
      DAYFLY_MAX_STALENESS_MS  = var.max_staleness_ms
      DAYFLY_LOG_LEVEL         = var.log_level
      DAYFLY_METRICS_NAMESPACE = var.metrics_namespace

      DAYFLY_TOKEN_JWKS     = var.token_jwks
      DAYFLY_TOKEN_ISSUER   = var.token_issuer
      DAYFLY_TOKEN_AUDIENCE = var.token_audience
      DAYFLY_TOKEN_RULES    = var.token_rules
      DAYFLY_TOKEN_CLAIM    = var.token_claim

      DAYFLY_ALLOW_ANONYMOUS = var.allow_anonymous

      DAYFLY_TOKEN_KEYS   = join(",", data.aws_secretsmanager_secret_version.token_keys[*].secret_string)
      DAYFLY_CLUSTER_KEYS = join(",", data.aws_secretsmanager_secret_version.cluster_keys[*].secret_string)
    }
  }

  lifecycle {
    precondition {
      condition     = var.confirm != "stored" || var.data_bucket != ""
      error_message = "Setting confirm to \"stored\" requires a data_bucket."
    }
  }

  logging_config {
    log_format = "Text"
    log_group  = aws_cloudwatch_log_group.replica.name
  }
}

# Do not retry: a late wake event is useless, because the next one arrives within a minute.
resource "aws_lambda_function_event_invoke_config" "replica" {
  function_name                = aws_lambda_function.replica.function_name
  maximum_retry_attempts       = 0
  maximum_event_age_in_seconds = 60
}

resource "aws_lambda_function_url" "replica" {
  function_name      = aws_lambda_function.replica.function_name
  authorization_type = var.auth_type
  invoke_mode        = "BUFFERED"

  dynamic "cors" {
    for_each = length(var.allow_origins) == 0 ? [] : [1]

    content {
      allow_origins = var.allow_origins
      allow_methods = ["GET", "HEAD", "POST", "PUT", "DELETE"]
      allow_headers = [
        "accept",
        "authorization",
        "content-type",
        "dayfly-after",
        "dayfly-authorization",
        "dayfly-context",
        "dayfly-fresh",
        "dayfly-observed",
        "dayfly-retry",
        "idempotency-key",
        "if-none-match",
        "last-event-id",
        "prefer",
        "x-amz-content-sha256",
        "x-amz-date",
        "x-amz-security-token",
      ]
      # Without these, a page cannot read session tokens or recognize incomplete responses.
      expose_headers = ["dayfly-complete", "dayfly-context", "dayfly-fresh", "dayfly-replica", "etag", "retry-after"]
      max_age        = 7200
    }
  }
}

# A public function URL needs two permissions: to use the URL, and to invoke the function through
# it.
resource "aws_lambda_permission" "use_url" {
  count = var.auth_type == "NONE" ? 1 : 0

  function_name          = aws_lambda_function.replica.function_name
  principal              = "*"
  action                 = "lambda:InvokeFunctionUrl"
  function_url_auth_type = "NONE"
}

resource "aws_lambda_permission" "invoke_by_url" {
  count = var.auth_type == "NONE" ? 1 : 0

  function_name            = aws_lambda_function.replica.function_name
  principal                = "*"
  action                   = "lambda:InvokeFunction"
  invoked_via_function_url = true
}

resource "aws_cloudwatch_log_group" "replica" {
  name              = "/aws/lambda/${var.name}"
  retention_in_days = 14
}

# Allows the function only to write logs, join its subnets, access its bucket prefix and invoke
# trigger_functions.
resource "aws_iam_role" "replica" {
  name = "${var.name}-replica"

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { Service = "lambda.amazonaws.com" }
      Action    = "sts:AssumeRole"
    }]
  })
}

resource "aws_iam_role_policy" "log" {
  name = "log"
  role = aws_iam_role.replica.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["logs:CreateLogStream", "logs:PutLogEvents"]
      Resource = "${aws_cloudwatch_log_group.replica.arn}:*"
    }]
  })
}

data "aws_partition" "current" {}

resource "aws_iam_role_policy_attachment" "network" {
  count = length(var.subnet_ids) == 0 ? 0 : 1

  role       = aws_iam_role.replica.name
  policy_arn = "arn:${data.aws_partition.current.partition}:iam::aws:policy/service-role/AWSLambdaVPCAccessExecutionRole"
}

resource "aws_iam_role_policy" "triggers" {
  count = length(var.trigger_functions) == 0 ? 0 : 1

  name = "triggers"
  role = aws_iam_role.replica.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect   = "Allow"
      Action   = ["lambda:InvokeFunction"]
      Resource = var.trigger_functions
    }]
  })
}

data "aws_s3_bucket" "data" {
  count  = var.data_bucket == "" ? 0 : 1
  bucket = var.data_bucket
}

resource "aws_iam_role_policy" "data" {
  count = var.data_bucket == "" ? 0 : 1

  name = "data"
  role = aws_iam_role.replica.id

  # Listing is not limited to the prefix: without ListBucket, S3 reports a missing object as access
  # denied.
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      {
        Effect   = "Allow"
        Action   = ["s3:ListBucket"]
        Resource = data.aws_s3_bucket.data[0].arn
      },
      {
        Effect   = "Allow"
        Action   = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"]
        Resource = "${data.aws_s3_bucket.data[0].arn}/dayfly/${var.cluster}/*"
      },
    ]
  })
}
