locals {
  alarms = {
    Errors   = { statistic = "Sum", threshold = 0, description = "An invocation has failed or timed out" }
    Duration = { statistic = "Maximum", threshold = 25000, description = "An invocation has run almost until its timeout" }
  }
}

resource "aws_cloudwatch_metric_alarm" "function" {
  for_each = local.alarms

  alarm_name          = "${var.name}-${lower(each.key)}"
  alarm_description   = each.value.description
  namespace           = "AWS/Lambda"
  metric_name         = each.key
  dimensions          = { FunctionName = aws_lambda_function.visits.function_name }
  statistic           = each.value.statistic
  period              = 300
  evaluation_periods  = 1
  comparison_operator = "GreaterThanThreshold"
  threshold           = each.value.threshold
  treat_missing_data  = "notBreaching"
  alarm_actions       = compact([var.alarm_topic])
}
