from django.db import migrations, models


class Migration(migrations.Migration):
    atomic = False
    dependencies = [("shop", "0001_orders")]
    operations = [
        migrations.AddField("Order", "delivery", models.DurationField(null=True)),
        migrations.RunSQL("CREATE INDEX CONCURRENTLY ON shop_order (item)"),
    ]
